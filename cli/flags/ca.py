"""The flag for an external certificate authority. `ca_files.py` reads the files that it names."""

import click

external_ca_option = click.option(
    "--external-ca",
    multiple=True,
    metavar="SPEC",
    help="Server that signs certificates: protocol=cfssl,url=URL[,cacert=FILE][,cert=FILE,key=FILE]; tried in order",
)

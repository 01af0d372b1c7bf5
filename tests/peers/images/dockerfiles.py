"""Parse every file below a folder as a Dockerfile, with our parser and with BuildKit's own, and compare.

    python tests/peers/images/dockerfiles.py FOLDER

Third-party Dockerfiles are not part of this repository. Exits with 1 if one is parsed differently; one that is parsed
alike but could not be built here is reported, and is not a failure.
"""

import argparse
import sys
from itertools import zip_longest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from lib.images.dockerfile_oracle import ours, theirs

from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.common.dockerfile.location import InvalidDockerfile


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    files = sorted(path for path in parser.parse_args().folder.rglob("*") if path.is_file())
    different = instructions = 0
    for file in files:
        text = file.read_text()
        here, there = ours(text), theirs(text)
        instructions += len(there or ())
        if here != there:
            different += 1
            one, other = next(pair for pair in zip_longest(here or (), there or ()) if pair[0] != pair[1])
            print(f"{file} is read differently\n  here:     {one}\n  BuildKit: {other}")
            continue
        try:
            parse_dockerfile(text)
        except InvalidDockerfile as error:
            print(f"{file} is refused: {error.message.splitlines()[0]}")
    print(f"{len(files) - different} of {len(files)} files with {instructions} instructions are read alike")
    sys.exit(1 if different or not files else 0)


if __name__ == "__main__":
    main()

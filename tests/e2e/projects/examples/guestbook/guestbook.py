"""Show and add the entries of a guestbook."""

import sqlite3
from pathlib import Path
from string import Template
from wsgiref.simple_server import make_server

database = sqlite3.connect("/data/guestbook.db", isolation_level=None)


def respond(method, path, body):
    if path == "/version":
        return "guestbook 1.0"
    if method == "POST":
        database.execute("insert into entries (message) values (?)", (body,))
    entries = "\n".join(message for (message,) in database.execute("select message from entries"))
    return Template(Path("templates/index.txt").read_text()).substitute(entries=entries)


def application(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], body)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]


make_server("", 8000, application).serve_forever()

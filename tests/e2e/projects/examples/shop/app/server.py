"""Take orders and list them with the products."""

import os
from contextlib import closing
from wsgiref.simple_server import make_server

import psycopg2


def respond(method, path, body):
    if path == "/version":
        return "shop 1.0"
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection, connection, connection.cursor() as cursor:
        if method == "POST":
            cursor.execute("insert into orders (note) values (%s)", (body,))
        cursor.execute("select name from products union all select note from orders")
        return "\n".join(text for (text,) in cursor)


def application(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], body)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]


make_server("", 8000, application).serve_forever()

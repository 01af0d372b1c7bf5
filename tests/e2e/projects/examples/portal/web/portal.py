"""A notice board that is stored in Redis."""

from pathlib import Path
from wsgiref.simple_server import make_server

from redis import Redis

password = Path("/run/secrets/store_password").read_text().strip()
store = Redis("store", password=password, decode_responses=True, socket_timeout=2)


def respond(method, path, body):
    if path == "/version":
        return f"portal 1.0, {Path('edition').read_text()}"
    if method == "POST":
        store.rpush("notices", body)
    return "\n".join(store.lrange("notices", 0, -1))


def application(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], body)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]


make_server("", 8000, application).serve_forever()

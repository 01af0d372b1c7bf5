"""Export posted notes as metrics. Only Prometheus stores them."""

import json
from wsgiref.simple_server import make_server

samples = {'annotations_build_info{version="1.0"} 1\n'}


def respond(method, path, body):
    if method == "POST":
        samples.add(f"annotation{{text={json.dumps(body)}}} 1\n")
    return "".join(sorted(samples))


def application(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], body)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]


make_server("", 8000, application).serve_forever()

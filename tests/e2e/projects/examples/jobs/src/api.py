"""Queue jobs and list their results."""

import os
import uuid
from wsgiref.simple_server import make_server

from redis import Redis

redis = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True, socket_timeout=4)


def respond(method, path, body):
    if path == "/ping":
        reply_key = f"reply:{uuid.uuid4()}"
        redis.rpush("pings", reply_key)
        reply = redis.blpop(reply_key, timeout=3)
        return reply[1] if reply else "no worker answered"
    if method == "POST":
        redis.rpush("jobs", body)
    return "\n".join(redis.lrange("results", 0, -1))


def application(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], body)
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]


make_server("", 8000, application).serve_forever()

"""Process queued jobs. The process exits if Redis is lost, and relies on its restart policy."""

import configparser
import os

from redis import Redis

settings = configparser.ConfigParser()
settings.read("/etc/jobs/worker.ini")
redis = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)

while True:
    queue, payload = redis.blpop(["pings", "jobs"])
    if queue == "pings":
        redis.rpush(payload, f"worker 1.0 measures in {settings['worker']['unit']}")
    else:
        with open("/var/spool/jobs/log", "a") as log:
            print(payload, file=log)
        redis.rpush("results", f"done: {payload}")

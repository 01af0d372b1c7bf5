"""Apply the migrations that the database has not seen yet."""

import os
from pathlib import Path

import psycopg2

with psycopg2.connect(os.environ["DATABASE_URL"]) as connection, connection.cursor() as cursor:
    cursor.execute("create table if not exists migrations (name text primary key)")
    for path in sorted(Path("migrations").glob("*.sql")):
        cursor.execute("insert into migrations values (%s) on conflict do nothing", (path.name,))
        if cursor.rowcount:
            cursor.execute(path.read_text())
            print("applied", path.name)

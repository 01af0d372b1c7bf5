"""A table in which long work notes its beginning and its end, and from which it learns when to end."""

import time

from django.db import connection


def note(entry: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO journal (entry) VALUES (%s)", [entry])


def entries() -> list[str]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT entry FROM journal ORDER BY id")
        return [entry for (entry,) in cursor.fetchall()]


def work_until_allowed(work: str) -> None:
    note(f"{work} begun")
    while f"{work} may end" not in entries():
        time.sleep(0.2)
    note(f"{work} done")

"""Password files are read as editors write them, and refused without being quoted."""

import pytest
from lib.routes.password_hashes import BCRYPT, SHA256, SHA512, SLOW_BCRYPT

from pyswarm.manager.features.routes.htpasswd import parse_htpasswd
from pyswarm.proto.errors import InvalidArgument


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_comments_line_endings_and_encodings(encoding: str):
    passwords = parse_htpasswd(f"zoë:{SLOW_BCRYPT}\r\n\r\n# staff\n bob:{SHA512}:Bob's laptop\n".encode(encoding))
    assert passwords.hashes == {"zoë": SLOW_BCRYPT, "bob": SHA512}
    assert passwords.check_milliseconds == 64
    assert SHA512 not in repr(passwords)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("# hunter2", "no user"),
        ("hunter2", "line 1 is not USER:HASH"),
        ("\nann:hunter2", "line 2 has no complete"),
        (f"ann:{BCRYPT[:-1]}", "no complete"),
        (f"ann:{SHA256}'", "no complete"),
        ("ann:$apr1$hunter2", "Apache's MD5"),
        ("ann:{SHA}hunter2", "SHA-1"),
        ("ann:$y$j9T$hunter2", "yescrypt"),
        (f"ann:{BCRYPT.replace('$05$', '$11$')}", "cost 11"),
        (f"ann:$5$rounds=50001{SHA256[2:]}", "50,001 rounds"),
        (f"hunter2\0:{BCRYPT}", "invalid user name"),
        (f"hunter2:{BCRYPT}\nhunter2:{BCRYPT}", "line 2 repeats"),
        ("".join(f"{number}:{SLOW_BCRYPT}\n" for number in range(40)), "40 hashes would delay"),
        ("hunter2\udcff", "not text"),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_unusable_files_are_refused(text: str, cause: str):
    with pytest.raises(InvalidArgument, match=cause) as error:
        parse_htpasswd(text.encode(errors="surrogateescape"))
    assert error.value.remedy
    assert "hunter2" not in error.value.message
    assert "$" not in error.value.message

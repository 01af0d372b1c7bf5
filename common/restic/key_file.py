"""Lower the cost of scrypt in the key file of a new repository. Blocking.

restic tunes scrypt to half a second to protect weak passwords, and has no option for that. Every restic process pays
it, three or four times per backup. Our passwords are derived from 256 random bits, so the cost protects nothing.
The format is described in restic's design document, under "Keys, Encryption and MAC".
"""

import hashlib
import os
from pathlib import Path
from typing import Final

import msgspec
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger

log = get_logger(__name__)

_SCRYPT_COST: Final = {"N": 16384, "r": 8, "p": 1}
"""restic's `DefaultKDFParams`, which take about 40 ms."""
_SCRYPT_MEMORY_BYTES_MAX: Final = 128 << 20
_NONCE_BYTES, _MAC_BYTES = 16, 16


class _KeyFile(Struct, frozen=True, forbid_unknown_fields=True):
    """`data` is the repository's master key, encrypted with a key that is derived from the password."""

    created: str
    username: str
    hostname: str
    kdf: str
    N: int
    r: int
    p: int
    salt: bytes
    data: bytes


def lower_scrypt_cost(repository: Path, password: str) -> None:
    """Replace the repository's only key file. A failure is logged: at every step, a valid key file exists."""
    try:
        (path,) = (repository / "keys").iterdir()
        old = msgspec.json.decode(path.read_bytes(), type=_KeyFile)
        new = replace(old, **_SCRYPT_COST, salt=os.urandom(len(old.salt)))
        master_key = _UserKey(old, password).decrypt(old.data)
        content = msgspec.json.encode(replace(new, data=_UserKey(new, password).encrypt(master_key)))
        new_path = path.with_name(hashlib.sha256(content).hexdigest())
        atomic_write(new_path, content, sync=Sync.FULL, mode=path.stat().st_mode & 0o777)
        path.unlink()
    except (OSError, ValueError, msgspec.DecodeError, InvalidSignature, UnsupportedAlgorithm) as error:
        log.warning(
            "failed to lower the scrypt cost of a new repository; its backups take up to 2 s longer",
            repository=repository,
            error=repr(error),
        )


class _UserKey:
    """AES-256 in counter mode with Poly1305-AES. A message is the nonce, the ciphertext and the MAC."""

    def __init__(self, file: _KeyFile, password: str) -> None:
        key = hashlib.scrypt(
            password.encode(), salt=file.salt, n=file.N, r=file.r, p=file.p, maxmem=_SCRYPT_MEMORY_BYTES_MAX, dklen=64
        )
        self._encryption_key, self._mac_k, self._mac_r = key[:32], key[32:48], key[48:]

    def encrypt(self, plaintext: bytes) -> bytes:
        nonce = os.urandom(_NONCE_BYTES)
        ciphertext = _aes_ctr(self._encryption_key, nonce, plaintext)
        return nonce + ciphertext + Poly1305.generate_tag(self._poly1305_key(nonce), ciphertext)

    def decrypt(self, message: bytes) -> bytes:
        """Raises InvalidSignature, also if restic has changed its algorithms."""
        nonce, ciphertext, mac = message[:_NONCE_BYTES], message[_NONCE_BYTES:-_MAC_BYTES], message[-_MAC_BYTES:]
        Poly1305.verify_tag(self._poly1305_key(nonce), ciphertext, mac)
        return _aes_ctr(self._encryption_key, nonce, ciphertext)

    def _poly1305_key(self, nonce: bytes) -> bytes:
        encrypted_nonce = _aes_ctr(self._mac_k, nonce, bytes(_NONCE_BYTES))  # the first block of the key stream
        return self._mac_r + encrypted_nonce


def _aes_ctr(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)

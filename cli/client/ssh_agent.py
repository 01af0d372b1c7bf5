"""SSH agent for build steps: proxy requests to a real agent, or serve them from key files.

Steps may list keys and request signatures. They cannot add or remove keys, lock the agent, or make it load a library.
The protocol is draft-miller-ssh-agent.
"""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm.proto.errors import InvalidArgument

Agent = str | Sequence[Any]
"""The path of an agent's socket, or private keys."""
Ask = Callable[[bytes], Awaitable[bytes]]

_AGENT_FAILURE, _REQUEST_IDENTITIES, _IDENTITIES_ANSWER, _SIGN_REQUEST, _SIGN_RESPONSE = (
    bytes([number]) for number in (5, 11, 12, 13, 14)
)
_RSA_SHA256, _RSA_SHA512 = 2, 4
_MESSAGE_BYTES_MAX = 256 * 1024
"""The same limit as OpenSSH's."""
_KEY_BYTES_MAX = 100 * 1024


def key_in(path: Path) -> Any:
    """Return the private key of a file. Raises InvalidArgument, OSError."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

    with path.open("rb") as file:
        data = file.read(_KEY_BYTES_MAX)
    load = serialization.load_ssh_private_key if b"OPENSSH PRIVATE" in data else serialization.load_pem_private_key
    remedy = 'If the key has a passphrase, add it to an agent: eval "$(ssh-agent)"; ssh-add KEY; then --ssh default.'
    try:
        key = load(data, None)
        _public_key_blob(key)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise InvalidArgument(f"failed to load a private key from {path}", remedy=remedy) from error
    if not isinstance(key, ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise InvalidArgument(f"unsupported key type in {path}: expected Ed25519, ECDSA or RSA", remedy=remedy)
    return key


async def converse(
    agent: Agent, heard: Callable[[], Awaitable[bytes]], say: Callable[[bytes], Awaitable[None]]
) -> None:
    """Serve one agent connection until it closes. `heard` receives data and `say` sends it. Raises OSError."""
    buffer = b""
    async with _open_agent(agent) as send_request:
        while data := await heard():
            buffer += data
            while len(buffer) >= 4:
                size = int.from_bytes(buffer[:4])
                if size > _MESSAGE_BYTES_MAX:
                    return
                if len(buffer) < 4 + size:
                    break
                message, buffer = _split_string(buffer)
                reply = (
                    await send_request(message)
                    if message[:1] in (_REQUEST_IDENTITIES, _SIGN_REQUEST)
                    else _AGENT_FAILURE
                )
                if not reply:
                    return
                await say(_string(reply))


@asynccontextmanager
async def _open_agent(agent: Agent) -> AsyncIterator[Ask]:
    async def reply_from_keys(message: bytes) -> bytes:
        return _reply_from_keys(agent, message)

    async def reply_from_agent(message: bytes) -> bytes:
        writer.write(_string(message))
        try:
            return await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
        except asyncio.IncompleteReadError:
            return b""

    if not isinstance(agent, str):
        yield reply_from_keys
        return
    reader, writer = await asyncio.open_unix_connection(agent)
    try:
        yield reply_from_agent
    finally:
        writer.close()


def _reply_from_keys(keys: Sequence[Any], message: bytes) -> bytes:
    by_blob = {_public_key_blob(key): key for key in keys}
    if message[:1] == _REQUEST_IDENTITIES:
        return (
            _IDENTITIES_ANSWER + len(by_blob).to_bytes(4) + b"".join(_string(blob) + _string(b"") for blob in by_blob)
        )
    blob, rest = _split_string(message[1:])
    data, flags = _split_string(rest)
    if blob not in by_blob:
        return _AGENT_FAILURE
    kind, signature = _sign(by_blob[blob], _split_string(blob)[0], data, int.from_bytes(flags[:4]))
    return _SIGN_RESPONSE + _string(_string(kind) + _string(signature)) if signature else _AGENT_FAILURE


def _sign(key: Any, kind: bytes, data: bytes, flags: int) -> tuple[bytes, bytes]:
    """Return the signature's algorithm name and its bytes. The bytes are empty for RSA with SHA-1, which is refused."""
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import padding, utils

    if kind == b"ssh-ed25519":
        return kind, key.sign(data)
    if kind == b"ssh-rsa":
        if flags & _RSA_SHA512:
            return b"rsa-sha2-512", key.sign(data, padding.PKCS1v15(), hashes.SHA512())
        return b"rsa-sha2-256", key.sign(data, padding.PKCS1v15(), hashes.SHA256()) if flags & _RSA_SHA256 else b""
    from cryptography.hazmat.primitives.asymmetric.ec import ECDSA

    digest = {256: hashes.SHA256(), 384: hashes.SHA384(), 521: hashes.SHA512()}[key.curve.key_size]
    numbers = utils.decode_dss_signature(key.sign(data, ECDSA(digest)))
    return kind, b"".join(_string(number.to_bytes(number.bit_length() // 8 + 1)) for number in numbers)


def _public_key_blob(key: Any) -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return b64decode(key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).split()[1])


def _string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _split_string(data: bytes) -> tuple[bytes, bytes]:
    """Return the first string and the rest."""
    end = 4 + int.from_bytes(data[:4])
    return data[4:end], data[end:]

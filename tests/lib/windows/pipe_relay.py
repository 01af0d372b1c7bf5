"""Connect a named pipe under Wine to an Engine's unix socket, in two halves: Windows' Python has no unix sockets.

    python.exe pipe_relay.py PIPE PORT                    under Wine: from the pipe to a loopback port
    python pipe_relay.py PORT SOCKET [SECRETS_DIRECTORY]  on Linux: from that port to the socket

With SECRETS_DIRECTORY, the source of a task's secrets is rewritten for a Linux Engine, which knows no drive letters.
"""

import asyncio
import re
import sys
from collections.abc import Callable

_SECRETS_SOURCE = re.compile(rb'"C:\\\\ProgramData\\\\pyswarm\\\\run\\\\pyswarm\\\\secrets\\\\(\w+)\\\\secrets"')


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, rewrite: Callable[[bytes], bytes]) -> None:
    try:
        while data := await reader.read(65536):
            writer.write(rewrite(data))
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()


async def _serve_pipe(pipe: str, port: str) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        engine_reader, engine_writer = await asyncio.open_connection("127.0.0.1", int(port))
        await asyncio.gather(_copy(reader, engine_writer, bytes), _copy(engine_reader, writer, bytes))

    loop = asyncio.get_running_loop()
    await loop.start_serving_pipe(lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(), relay), pipe)


async def _serve_port(port: str, socket: str, secrets_directory: str = "") -> None:
    def rewrite(data: bytes) -> bytes:
        """Padded with spaces, which keeps the Content-Length right."""
        if not secrets_directory:
            return data
        source = b'"%s/%%s/secrets"' % secrets_directory.encode()
        return _SECRETS_SOURCE.sub(lambda match: (source % match[1]).ljust(len(match[0])), data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            engine_reader, engine_writer = await asyncio.open_unix_connection(socket)
        except OSError:
            writer.close()
            return
        await asyncio.gather(_copy(reader, engine_writer, rewrite), _copy(engine_reader, writer, bytes))

    await asyncio.start_server(relay, "127.0.0.1", int(port))


async def _main() -> None:
    await (_serve_pipe if sys.platform == "win32" else _serve_port)(*sys.argv[1:])
    print("listening", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_main())

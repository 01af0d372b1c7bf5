"""Stands in for aiohttp, which takes 5 MiB, and imports it when one of its names is first read."""

import ssl
import threading
from types import ModuleType
from typing import Any

from pyswarm.agent_runtime.threads import run_to_completion

_lock = threading.Lock()
_aiohttp: ModuleType | None = None


def __getattr__(name: str) -> Any:
    if name.startswith("__"):  # the import system looks for `__path__`
        raise AttributeError(name)
    return getattr(load(), name)


def create_url(url: str, *, encoded: bool = False) -> Any:
    """Stands in for `yarl.URL`, aiohttp's URL class, which takes another MiB."""
    from yarl import URL

    return URL(url, encoded=encoded)


async def load_in_thread() -> None:
    """Import aiohttp without blocking the event loop: the import takes 0.15 s."""
    if _aiohttp is None:
        await run_to_completion(load)


def load() -> ModuleType:
    """Import aiohttp without letting it load the system's CAs (trust_store.py). Other threads can still load them."""
    global _aiohttp
    with _lock:
        if _aiohttp is None:
            importer, load_default_cas = threading.current_thread(), ssl.SSLContext.set_default_verify_paths

            def load_unless_importing(context: ssl.SSLContext) -> None:
                if threading.current_thread() is not importer:
                    load_default_cas(context)

            ssl.SSLContext.set_default_verify_paths = load_unless_importing  # type: ignore[method-assign,assignment]
            try:
                import aiohttp
            finally:
                ssl.SSLContext.set_default_verify_paths = load_default_cas  # type: ignore[method-assign]
            _aiohttp = aiohttp
        return _aiohttp

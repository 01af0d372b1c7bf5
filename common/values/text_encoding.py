"""Detect a text file's encoding from its byte order mark. Windows writes UTF-16, or UTF-8 with a BOM."""

import codecs


def encoding_of(content: bytes) -> str:
    """Return the name of the codec that decodes the content and drops the BOM."""
    return "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"

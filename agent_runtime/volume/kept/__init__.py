"""Kept files: what a merge or the end of a private copy would otherwise lose (docs/decisions/233-kept-files.md)."""

"""Kept files: what a merge or the end of a private copy would otherwise lose.

See docs/contributing/decisions/kept-files.md.
"""

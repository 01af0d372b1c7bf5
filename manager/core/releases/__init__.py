"""Releases: a deploy as a stored object that the leader carries out (pure). See docs/contributing/design/up.md."""

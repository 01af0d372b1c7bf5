"""Helpers for installation tests: built packages and throw-away machines to install them on."""

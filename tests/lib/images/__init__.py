"""Helpers for image tests: in-memory images, real and faulty registries, build clients and Git servers."""

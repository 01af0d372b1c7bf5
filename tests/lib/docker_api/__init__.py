"""Clients and harnesses for tests of the Docker Engine API and of the BuildKit protocol it serves."""

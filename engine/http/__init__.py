"""The HTTP server for Docker's clients: connections, requests, responses and routing.

It knows nothing about containers or the cluster; the endpoints are in `routes/`.
"""

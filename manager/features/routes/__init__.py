"""HTTP and HTTPS routes: their checks, the proxy service that the leader maintains for them, and its certificates."""

"""Registry client: the OCI distribution protocol, authentication, proxies, retries, pull and push."""

"""Certificates of HTTPS routes: from an ACME server, from the local CA, or from a user's secret.

The leader runs loop.py, which stores each certificate as a secret. sources.py, records.py, challenge_records.py,
schedule.py and status.py decide. job_main.py, self_test.py, acme_client.py, dns_lookup.py and dns_provider.py block,
and run only in a child process. Nothing here configures the proxy.
"""

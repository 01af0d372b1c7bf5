"""Certificates of HTTPS routes: from an ACME server, from the local CA, or from a user's secret.

The leader runs loop.py, which stores each certificate as a secret. sources.py, records.py, schedule.py and status.py
decide. job_main.py, self_test.py and acme_client.py block, and run only in a child process. Nothing here configures the
proxy.
"""

"""The Prometheus exporter behind `pyswarm metrics`, with its alert rules and its Grafana dashboard.

It is a client, with the rights of the user who runs it. The managers count and aggregate (manager/features/metrics);
this package names the metrics and serves them.
"""

"""Small helpers that know nothing of clusters: waits, ports, locks, caches, users and mount namespaces."""

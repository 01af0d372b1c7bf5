"""The dashboard in a browser, receivers of notifications, and a log collector."""

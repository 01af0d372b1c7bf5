"""In-memory fakes of the product's APIs and of systemd, and harnesses that run real components on them."""

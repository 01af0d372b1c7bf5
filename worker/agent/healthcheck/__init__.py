"""Health and readiness checks of containers: probes, their state machine, and reports to the runtime."""

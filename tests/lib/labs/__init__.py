"""Real daemons on hosts made of namespaces: starting a lab, driving it, and its faults."""

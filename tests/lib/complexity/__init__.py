"""Measure algorithmic complexity by counting steps, with adversarial inputs for every text parser."""

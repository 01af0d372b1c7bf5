"""What pyswarm adds to the core, one folder each. Its `feature.py` says what it adds, and catalogue.py lists them."""

"""Convert cluster objects to Docker's JSON, and parse specs from it (pure).

Networks and containers are in the parent package.
"""

"""Convert cluster objects to and from Docker's JSON (pure). Networks and containers are in the parent package."""

"""pyswarm's side of a migration: give it the images, secrets and volumes, and run the services and containers."""

"""`pyswarm compose`: Docker Compose's verbs, as thin layers over the commands for services and over `up`."""

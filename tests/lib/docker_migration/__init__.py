"""Labs with real Docker daemons for `pyswarm migrate`, and what must hold throughout a migration."""

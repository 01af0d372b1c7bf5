"""Flag definitions and parsing: Click types, and conversion of flags to specs."""

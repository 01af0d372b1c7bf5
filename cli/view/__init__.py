"""Output formatting: model objects → rows → tables, templates and JSON (the time `now` is passed in)."""

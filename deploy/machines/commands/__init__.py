"""`pyswarm deploy …`: flags, prompts and tables. The logic is in `steps/`; no provider is referred to by name here."""

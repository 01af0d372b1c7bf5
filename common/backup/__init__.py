"""The encrypted cluster backup file: its format, its key and its metadata."""

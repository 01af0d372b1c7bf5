"""Commands for services and their tasks. Code shared with other commands is in the parent package."""

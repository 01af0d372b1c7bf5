"""Commands for networks. Code shared with other commands is in the parent package."""

"""Commands for stacks. Code shared with other commands is in the parent package."""

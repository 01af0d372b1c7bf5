"""Commands for this node's containers. Code shared with other commands is in the parent package."""

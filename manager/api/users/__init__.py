"""Users who are not root: their records, keys and invitations. What a role may do is decided in manager/api/access/."""

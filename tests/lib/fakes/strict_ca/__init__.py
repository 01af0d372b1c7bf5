"""An ACME server (RFC 8555, RFC 9773) that is as strict as Boulder, the server of Let's Encrypt.

Its behaviour follows Boulder's wfe2, ra, sa and ratelimits packages at commit 2d00c8e2. It shares no code with the
client or its libraries. It lacks orders for several names, DNS challenges, redirects, revocation and key changes.
"""

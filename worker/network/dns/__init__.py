"""The worker's side of DNS: `controller.py` writes the file that the server in `worker/dns` answers from.

`entries.py` derives the records from the views, and `rules.py` has the nftables rules. Both are pure.
"""

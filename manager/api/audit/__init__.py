"""The audit log: who changed what, and what was refused.

auditor.py creates the records, and the store replicates records of changes. log.py and files.py keep them on each
manager's disk; query.py and merge.py read them back for manager/api/identity/audit.py. Authorization is decided
elsewhere.
"""

"""Read from the store where volumes have their data, and where it survives a loss (pure).

Placement, drains and the removal of nodes obey these records whether or not the feature that writes them is working.
Backups, moves, standbys and everything else that changes a volume is in manager/features/volumes.
"""

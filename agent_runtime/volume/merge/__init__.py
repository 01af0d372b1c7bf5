"""Bring the files of a project's folder up to date in its volume, and keep what programs have written there.

`plan.py` decides what changes, `losses.py` how the earlier files are kept, and `undo.py` what a rollback restores.
`files.py` reads and changes the volume, `folder.py` makes that repeatable, and `merger.py` serves the agent.
docs/contributing/decisions/merged-folders.md has the reasons.
"""

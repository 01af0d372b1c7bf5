"""The settings of a service or container, one subject in each module: mounts, devices, placement, logging (pure).

A module here parses, formats, checks and interprets its part of a spec, so that flags, stack files and Docker's JSON
give it the same meaning. Single values belong in `values`. What also depends on the state of a task or on a node
belongs in `rules`, and the checks of a whole spec in `validation`; neither is imported here.
"""

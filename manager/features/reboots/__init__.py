"""Rolling reboots: the stored operation, its pure planner, the dry run and the leader's loop."""

"""The `ssh` provider, for existing machines that the user can log in to. It creates and deletes no machines."""

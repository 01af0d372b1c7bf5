"""What the volume state machine does differently for the driver `cluster`: epochs, standbys and pool reports (pure)."""

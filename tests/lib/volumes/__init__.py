"""Real pools, backup stores, databases and labs for tests of volumes."""

"""The replicated object store: immutable snapshots, indexes, changes and apply; watch and writer do the I/O."""

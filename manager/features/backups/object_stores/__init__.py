"""List the repositories of a backup target in S3, Azure Blob Storage or a directory, which restic cannot do."""

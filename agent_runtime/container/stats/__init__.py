"""Container statistics: resource usage and process lists, read from cgroups and /proc."""

"""Copy a stack's data for a preview or a rehearsal, keep the copy isolated, and remove a rehearsal afterwards."""

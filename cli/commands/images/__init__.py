"""Commands that build, pull, push, save, load and remove images."""

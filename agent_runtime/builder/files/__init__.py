"""Input files of a build: fetched from the client, HTTP, git or other stages, then selected, hashed and copied.

`plan` decides what is done with them.
"""

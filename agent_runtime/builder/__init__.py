"""Image builder: creates images on this node from a Dockerfile, a container or a tar archive.

`plan` decides what a build does, `files` fetches and copies files, and `build` executes the steps. The daemon imports
only `servicer`, which imports the rest on first use. Layers and names are stored by `image`.
"""

"""Parse Dockerfiles and their ignore files as BuildKit does. Pure.

`lines` splits the text into instructions, `values` splits each into its parts, and `instructions` validates them and
groups them into stages. `words` expands variables, and `image_config` applies the instructions that only change an
image's config. The runtime's `builder` plans and runs the build.
"""

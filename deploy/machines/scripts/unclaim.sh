# Remove the deployment's marker files, and nothing else.
rm -rf "$marks"

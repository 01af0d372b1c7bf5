# OpenTofu with the Docker provider. An empty plan after each apply shows that the provider reads back what it wrote.
# needs: opentofu
# short: no
cd opentofu; printf 'provider_installation {\n  filesystem_mirror { path = "%s" }\n}\n' $CLIENTS/opentofu/plugins >$HOME/.tofurc
export CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1 TF_CLI_ARGS=-no-color TF_VAR_image=$I TF_VAR_publish_mode=$PUBLISH_MODE TF_VAR_word=first; tofu() { logged $CLIENTS/opentofu/bin/tofu "$@"; }
quietly tofu init && tofu version -json | jq -r '.terraform_version, .provider_selections[]'
changes() { quietly tofu plan -out plan && tofu show -json plan | jq -r '.resource_changes[] | select(.change.actions != ["no-op"]) | "\(.address) \(.change.actions) \(.change.replace_paths)"'; }
tofu apply -auto-approve | grep '^Apply complete'
eventually first fetch http://10.77.1.1:8101/word; eventually first fetch http://10.77.1.1:8102/word
docker exec $(docker ps -qf name=tofu-service) cat /run/secrets/password
changes
TF_VAR_word=second; changes
tofu apply -auto-approve | grep '^Apply complete'
eventually second fetch http://10.77.1.1:8101/word; eventually second fetch http://10.77.1.1:8102/word
changes
tofu destroy -auto-approve | grep '^Destroy complete'
eventually '<>' eval 'echo "<$(for kind in container service network volume secret config; do docker $kind ls | grep tofu; done)>"'

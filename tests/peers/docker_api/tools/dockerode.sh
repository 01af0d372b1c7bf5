# dockerode, the client for Node.js: containers, exec, archives, builds, events and a service.
# needs: npm
export NODE_PATH=$CLIENTS/npm/node_modules; $NODE -p 'require("dockerode/package.json").version'
logged $NODE with_dockerode.js autoRemove
logged $NODE with_dockerode.js container
logged $NODE with_dockerode.js image
logged $NODE with_dockerode.js service

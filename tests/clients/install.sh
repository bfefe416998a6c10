#!/usr/bin/env bash
# Installs the client libraries that the tests run into the given directory, unless they are already there.
set -euo pipefail

folder=${1:?the folder to put them in}
mkdir -p "$folder"
python=(redis==8.2.1 riak==2.7.0 schemathesis==4.32.5 django==5.2.20 django-redis==7.0.0 flask-caching==2.5.1
    celery==5.7.0 kombu==5.7.0 msgpack==1.2.4 huey==3.6.3 dramatiq==2.2.1 rq==3.1.0 pytest-redis==5.0.1
    channels==4.3.2 channels-redis==4.3.0)
# arq requires an older redis-py, so it has a directory of its own.
arq=(arq==0.28.0 redis==5.3.1)
langgraph=(langgraph==1.3.6 langgraph-checkpoint-redis==0.5.2 redisvl==0.30.0)
node=(redis@6.4.0 nodiak@0.4.4 ioredis@6.2.0 rate-limiter-flexible@11.10.0 connect-redis@11.0.0 express-session@1.19.0
    socket.io@4.8.4 socket.io-client@4.8.4 @socket.io/redis-adapter@8.3.0 bull@4.16.5 bullmq@6.9.14)
wanted="${python[*]} ${arq[*]} ${langgraph[*]} ${node[*]}"
[[ $(cat "$folder/installed" 2>/dev/null) == "$wanted" ]] && exit 0

pip=(python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore --upgrade)
"${pip[@]}" --target "$folder/python" "${python[@]}"
"${pip[@]}" --target "$folder/arq" "${arq[@]}"
"${pip[@]}" --target "$folder/langgraph" --no-compile "${langgraph[@]}"
npm install --silent --no-audit --no-fund --prefix "$folder" "${node[@]}"
echo "$wanted" >"$folder/installed"

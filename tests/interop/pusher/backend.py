"""Calls Pusher's Python library. Each line of input is a JSON array of a method and its arguments."""
import json
import sys

import pusher

app = json.loads(sys.argv[1])
client = pusher.Pusher(app["appId"], app["key"], app["secret"], host=app["host"], port=app["port"], ssl=False,
                       timeout=30, encryption_master_key_base64=app["encryptionMasterKeyBase64"])
for line in sys.stdin:
    method, *arguments = json.loads(line)
    try:
        reply = {"result": getattr(client, method)(*arguments)}
    except pusher.errors.PusherError as error:
        reply = {"error": repr(error)}
    print(json.dumps(reply, default=bytes.decode), flush=True)

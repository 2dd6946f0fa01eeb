"""Call a function of client.py for each line of JSON on standard input, and print its result."""

import json
import sys
from importlib import import_module

import django
from django.db import connection

django.setup()
client = import_module(f"{__package__}.client")

for line in sys.stdin:
    function, arguments, options = json.loads(line)
    result = getattr(client, function)(*arguments, **options)
    connection.close()  # the next call may follow an outage
    print(json.dumps(result), flush=True)

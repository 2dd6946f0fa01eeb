"""Each function whose name begins with `check_` runs inside the project, in the public schema.

It starts with empty queues, and with the user 1 and the orders 1 to 9 in both tenants.
"""

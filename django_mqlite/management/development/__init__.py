"""The processes of `manage.py rundev`: the web server, a worker, and the guard that ends both."""

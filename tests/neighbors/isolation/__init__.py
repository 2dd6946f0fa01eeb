"""An app of the tenants acme and globex. test_tenant_isolation.py runs the functions in checks/."""

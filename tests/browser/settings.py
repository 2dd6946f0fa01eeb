"""The example project with a handler, so that its admin has the pages of plain messages too."""

from django.utils.csp import CSP

from example_project.settings import *  # noqa: F403
from example_project.settings import MIDDLEWARE, MQLITE, TEMPLATES

MQLITE["HANDLERS"] = ["tests.browser.handlers"]
MQLITE["QUEUES"]["order-events"]["retain_completed"] = 3_600

# One test enforces this policy.
MIDDLEWARE += ["django.middleware.csp.ContentSecurityPolicyMiddleware"]
TEMPLATES[0]["OPTIONS"]["context_processors"] += ["django.template.context_processors.csp"]
SECURE_CSP_REPORT_ONLY = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}

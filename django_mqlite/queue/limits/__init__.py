"""Apply and change the limits of a queue. `django_mqlite/limits/` has their logic.

`claims` takes the messages that the limits allow, `settles` has what a settle changes, `keys` and
`pauses` have the public operations, and `turns` keeps the order of keys up to date.
"""

"""One test for each private API of a library that the package uses, so that a change is noticed."""

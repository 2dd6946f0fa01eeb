"""The tests of each rule of docs/development/conformance.md; the mark `rule` has its number."""

# The Go linters of .ci/run: go vet, staticcheck, errcheck, ineffassign and unused.
version: "2"
linters:
  default: standard
  exclusions:
    # Allows unchecked errors from closing, printing and removing files.
    presets: [std-error-handling]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0

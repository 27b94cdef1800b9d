--- The path of the SQLite extension that `make spec-modules` builds from spec/support/tiny.c.
return (package.cpath:match "[^;]+":gsub("%?", "spec/support/tiny"))

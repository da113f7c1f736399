type: sqlite
dsn: file:search.db?cache=shared

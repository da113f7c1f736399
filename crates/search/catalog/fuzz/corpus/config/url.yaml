type: postgres
dsn: "postgres://u:p%40w@[::1]:5433,db/fleet?sslmode=verify-full&search_path=a"
queryTimeout: 5s

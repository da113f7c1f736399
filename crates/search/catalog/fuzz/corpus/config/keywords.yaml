type: postgres
dsn: host=db password='a\' b' dbname = fleet
connPool: {maxOpenConns: 4}
params: {connect_timeout: 3}

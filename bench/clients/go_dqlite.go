// go WORKLOAD ADDRESS SECONDS COUNT: the workloads with go-dqlite's driver for
// database/sql. run.lua describes the arguments and the output.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/canonical/go-dqlite/client"
	"github.com/canonical/go-dqlite/driver"
)

const (
	keys        = 10000
	readers     = 64
	connections = 8

	selectByKeySQL = "SELECT id, name, score FROM point WHERE id = ?"
	selectStarSQL  = "SELECT * FROM point WHERE id = ?"
	selectRowsSQL  = "SELECT id, name, score, size, data, note FROM wide LIMIT ?"
	insertSQL      = "INSERT INTO sink (n, m) VALUES (?, ?)"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

var lastKey atomic.Int64

func nextKey() int64 {
	return lastKey.Add(1)%keys + 1
}

func scanPoint(row *sql.Row) {
	var id int64
	var name string
	var score float64
	check(row.Scan(&id, &name, &score))
}

func selectRows(db *sql.DB, count int) {
	var id, size int64
	var name string
	var score float64
	var data []byte
	var note sql.NullString
	rows := must(db.Query(selectRowsSQL, count))
	for ; rows.Next(); count-- {
		check(rows.Scan(&id, &name, &score, &size, &data, &note))
	}
	check(rows.Err())
	if count != 0 {
		log.Fatalf("%d rows are missing", count)
	}
}

func transaction(db *sql.DB, count int) {
	tx := must(db.Begin())
	statement := must(tx.Prepare(insertSQL))
	for i := 0; i < count; i++ {
		must(statement.Exec(i, i*3))
	}
	check(tx.Commit())
}

func importRows(db *sql.DB, count int) {
	tx := must(db.Begin())
	for i := 0; i < count; i++ {
		must(tx.Exec(fmt.Sprintf("INSERT INTO sink (n, m) VALUES (%d, %d)", i, i*3)))
	}
	check(tx.Commit())
}

func pool(db *sql.DB, count int) {
	var group sync.WaitGroup
	var started atomic.Int64
	statement := must(db.Prepare(selectByKeySQL))
	defer statement.Close()
	group.Add(readers)
	for i := 0; i < readers; i++ {
		go func() {
			defer group.Done()
			for started.Add(1) <= int64(count) {
				scanPoint(statement.QueryRow(nextKey()))
			}
		}()
	}
	group.Wait()
}

// A workload runs one batch of count operations.
type workload func(db *sql.DB, count int)

func repeat(operation func(db *sql.DB, i int)) workload {
	return func(db *sql.DB, count int) {
		for i := 0; i < count; i++ {
			operation(db, i)
		}
	}
}

var workloads = map[string]workload{
	"select_1":        repeat(func(db *sql.DB, i int) { check(db.QueryRow("SELECT 1").Scan(&i)) }),
	"select_by_key":   repeat(func(db *sql.DB, _ int) { scanPoint(db.QueryRow(selectByKeySQL, nextKey())) }),
	"select_star":     repeat(func(db *sql.DB, _ int) { scanPoint(db.QueryRow(selectStarSQL, nextKey())) }),
	"select_100_rows": repeat(func(db *sql.DB, _ int) { selectRows(db, 100) }),
	"large_result":    selectRows,
	"insert":          repeat(func(db *sql.DB, i int) { must(db.Exec(insertSQL, i, i*3)) }),
	"transaction":     transaction,
	"import":          importRows,
	"pool":            pool,
}

// runFor returns the operations per second.
func runFor(seconds float64, run workload, db *sql.DB, count int) float64 {
	start, batches := time.Now(), 0
	for ; batches == 0 || time.Since(start).Seconds() < seconds; batches++ {
		run(db, count)
	}
	return float64(batches*count) / time.Since(start).Seconds()
}

func open(address string) *sql.DB {
	store := client.NewInmemNodeStore()
	check(store.Set(context.Background(), []client.NodeInfo{{Address: address}}))
	silent := driver.WithLogFunc(func(client.LogLevel, string, ...interface{}) {})
	sql.Register("dqlite", must(driver.New(store, silent)))
	db := must(sql.Open("dqlite", "bench"))
	db.SetMaxOpenConns(connections)
	db.SetMaxIdleConns(connections)
	return db
}

func main() {
	if len(os.Args) != 5 || workloads[os.Args[1]] == nil {
		log.Fatal("usage: go WORKLOAD ADDRESS SECONDS COUNT")
	}
	run, db := workloads[os.Args[1]], open(os.Args[2])
	seconds, count := must(strconv.ParseFloat(os.Args[3], 64)), must(strconv.Atoi(os.Args[4]))
	runFor(seconds/5, run, db, count)
	fmt.Println(runFor(seconds, run, db, count))
}

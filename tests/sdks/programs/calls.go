// Makes calls with MinIO's Go SDK, and prints one outcome per line. Arguments: port, access key, secret key.
package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/lifecycle"
	"github.com/minio/minio-go/v7/pkg/tags"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

var transport = must(minio.DefaultTransport(false))

func call(name string, work func() any) {
	defer func() {
		if failure := recover(); failure != nil {
			// MinIO resets the connection of an upload that it has refused unread, possibly after the next request.
			transport.CloseIdleConnections()
			if code := minio.ToErrorResponse(failure.(error)).Code; code != "" {
				failure = code
			}
			fmt.Printf("%s\terror %v\n", name, failure)
		}
	}()
	outcome := work()
	if err, failed := outcome.(error); failed {
		panic(err)
	}
	fmt.Printf("%s\t%v\n", name, outcome)
}

func main() {
	const b, locked, size = "golang", "golang-locked", 6 << 20
	x, host := context.Background(), "127.0.0.1:"+os.Args[1]
	keys := credentials.NewStaticV4(os.Args[2], os.Args[3], "")
	c := must(minio.New(host, &minio.Options{Creds: keys, TrailingHeaders: true, MaxRetries: 1, Transport: transport}))
	type putting = minio.PutObjectOptions
	type getting = minio.GetObjectOptions
	put := func(bucket, key, body string, options putting) minio.UploadInfo {
		return must(c.PutObject(x, bucket, key, strings.NewReader(body), int64(len(body)), options))
	}
	read := func(bucket, key string, options getting) string {
		return string(must(io.ReadAll(must(c.GetObject(x, bucket, key, options)))))
	}
	names := func(options minio.ListObjectsOptions) (found []string) {
		for object := range c.ListObjects(x, b, options) {
			found = append(found, must(object.Key, object.Err))
		}
		return
	}
	fetch := func(url string) string { return string(must(io.ReadAll(must(http.Get(url)).Body))) }
	from := func(key string) minio.CopySrcOptions { return minio.CopySrcOptions{Bucket: b, Object: key} }
	to := func(key string) minio.CopyDestOptions { return minio.CopyDestOptions{Bucket: b, Object: key} }
	all, labels, large := minio.ListObjectsOptions{Recursive: true}, must(tags.ParseObjectTags("a=b")), strings.Repeat("x", size)
	var version string

	call("make bucket", func() any { check(c.MakeBucket(x, b, minio.MakeBucketOptions{})); return must(c.BucketExists(x, b)) })
	call("make bucket again", func() any { return c.MakeBucket(x, b, minio.MakeBucketOptions{}) })
	call("put odd keys", func() any {
		for _, key := range []string{"p+q", "p q", "z/ü&%.txt", "z/2"} {
			put(b, key, key, putting{})
		}
		return names(all)
	})
	call("list folders", func() any { return names(minio.ListObjectsOptions{UseV1: true, MaxKeys: 1}) })
	call("empty object", func() any { return put(b, "empty", "", putting{}).ETag })
	call("metadata", func() any {
		put(b, "m", "hello", putting{ContentType: "text/plain", UserMetadata: map[string]string{"colour": "red"}})
		stat := must(c.StatObject(x, b, "m", getting{}))
		return []any{stat.Size, stat.ETag, stat.ContentType, stat.UserMetadata}
	})
	call("range", func() any { options := getting{}; check(options.SetRange(1, 3)); return read(b, "m", options) })
	call("missing key", func() any { return read(b, "none", getting{}) })
	call("stat in a missing bucket", func() any {
		direct := must(minio.New(host, &minio.Options{Creds: keys, Region: "us-east-1"}))
		return must(direct.StatObject(x, "no-bucket", "k", getting{}))
	})
	call("copy a key with a plus", func() any { must(c.CopyObject(x, to("copy"), from("p+q"))); return read(b, "copy", getting{}) })
	call("multipart", func() any { return put(b, "large", large, putting{PartSize: 5 << 20}).ETag })
	call("stream", func() any {
		return must(c.PutObject(x, b, "stream", strings.NewReader(large), -1, putting{PartSize: 5 << 20})).ETag
	})
	call("checksum", func() any {
		return put(b, "sum", large, putting{PartSize: 5 << 20, Checksum: minio.ChecksumSHA256}).ChecksumSHA256
	})
	call("attributes", func() any {
		return must(c.GetObjectAttributes(x, b, "large", minio.ObjectAttributesOptions{})).ObjectSize
	})
	call("compose", func() any {
		must(c.ComposeObject(x, to("both"), from("large"), from("p+q")))
		return read(b, "both", getting{})[size:]
	})
	call("if-match any", func() any { options := putting{}; options.SetMatchETag("*"); return put(b, "m", "hello", options).ETag })
	call("if-none-match other", func() any {
		options := putting{}
		options.SetMatchETagExcept("abc")
		return put(b, "m", "hello", options).ETag
	})
	call("if-none-match any", func() any {
		options := putting{}
		options.SetMatchETagExcept("*")
		return put(b, "m", "hello", options).ETag
	})
	call("object tags", func() any {
		check(c.PutObjectTagging(x, b, "m", labels, minio.PutObjectTaggingOptions{}))
		return must(c.GetObjectTagging(x, b, "m", minio.GetObjectTaggingOptions{}))
	})
	call("bucket tags", func() any { check(c.SetBucketTagging(x, b, labels)); return must(c.GetBucketTagging(x, b)) })
	call("remove bucket tags", func() any { check(c.RemoveBucketTagging(x, b)); return must(c.GetBucketTagging(x, b)) })
	call("lifecycle", func() any {
		rule := lifecycle.Rule{ID: "a", Status: "Enabled", Expiration: lifecycle.Expiration{Days: 9}}
		check(c.SetBucketLifecycle(x, b, &lifecycle.Configuration{Rules: []lifecycle.Rule{rule}}))
		check(c.SetBucketLifecycle(x, b, must(c.GetBucketLifecycle(x, b))))
		return must(c.GetBucketLifecycle(x, b)).Rules[0].Expiration.Days
	})
	call("remove notifications", func() any { return c.RemoveAllBucketNotification(x, b) })
	call("policy", func() any {
		statement := `{"Effect":"Allow","Principal":{"AWS":["*"]},"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::golang/*"]}`
		check(c.SetBucketPolicy(x, b, `{"Version":"2012-10-17","Statement":[`+statement+`]}`))
		return fetch("http://" + host + "/golang/m")
	})
	call("presigned get", func() any { return fetch(must(c.PresignedGetObject(x, b, "p+q", time.Hour, nil)).String()) })
	call("assume role", func() any {
		session := must(credentials.NewSTSAssumeRole("http://"+host, credentials.STSAssumeRoleOptions{AccessKey: os.Args[2], SecretKey: os.Args[3]}))
		return must(must(minio.New(host, &minio.Options{Creds: session})).BucketExists(x, b))
	})
	call("locked bucket", func() any {
		check(c.MakeBucket(x, locked, minio.MakeBucketOptions{ObjectLocking: true}))
		return must(c.GetBucketVersioning(x, locked)).Status
	})
	call("versions", func() any {
		version = put(locked, "k", "one", putting{}).VersionID
		check(c.RemoveObject(x, locked, "k", minio.RemoveObjectOptions{}))
		return read(locked, "k", getting{VersionID: version})
	})
	call("retention", func() any {
		mode, until := minio.Governance, time.Now().Add(time.Hour).In(time.FixedZone("", 3600))
		return c.PutObjectRetention(x, locked, "k", minio.PutObjectRetentionOptions{Mode: &mode, RetainUntilDate: &until, VersionID: version})
	})
	call("remove a retained version", func() any { return c.RemoveObject(x, locked, "k", minio.RemoveObjectOptions{VersionID: version}) })
	call("bypass governance", func() any {
		return c.RemoveObject(x, locked, "k", minio.RemoveObjectOptions{VersionID: version, GovernanceBypass: true})
	})
	call("remove a bucket with objects", func() any { return c.RemoveBucket(x, b) })
	call("remove listed objects", func() any {
		for failure := range c.RemoveObjects(x, b, c.ListObjects(x, b, all), minio.RemoveObjectsOptions{}) {
			check(failure.Err)
		}
		return names(all)
	})
	call("remove bucket", func() any { check(c.RemoveBucket(x, b)); return must(c.BucketExists(x, b)) })
}

import io.minio.*;
import io.minio.errors.ErrorResponseException;
import io.minio.messages.*;
import java.io.ByteArrayInputStream;
import java.net.URI;
import java.time.ZonedDateTime;
import java.util.*;
import java.util.concurrent.Callable;

/** Makes calls with MinIO's Java SDK, and prints one outcome per line. Arguments: port, access key, secret key. */
public class Calls {
  static final String B = "java", LOCKED = "java-locked";
  static MinioClient c;
  static String version;

  static void call(String name, Callable<Object> work) {
    Object outcome;
    try {
      outcome = work.call();
    } catch (ErrorResponseException error) {
      outcome = "error " + error.errorResponse().code();
    } catch (Exception error) {
      outcome = "error " + error.toString().replace('\n', ' ');
    }
    System.out.println(name + "\t" + outcome);
  }

  static ObjectWriteResponse put(String bucket, String key, String body, Map<String, String> headers) throws Exception {
    var stream = new ByteArrayInputStream(body.getBytes());
    return c.putObject(PutObjectArgs.builder().bucket(bucket).object(key).headers(headers).stream(stream, -1, 5 << 20).build());
  }

  static GetObjectArgs.Builder object(String key) {
    return GetObjectArgs.builder().bucket(B).object(key);
  }

  static String read(GetObjectArgs.Builder object) throws Exception {
    return new String(c.getObject(object.build()).readAllBytes());
  }

  static String fetch(String url) throws Exception {
    return new String(URI.create(url).toURL().openStream().readAllBytes());
  }

  static List<String> names(ListObjectsArgs.Builder listing) throws Exception {
    var found = new ArrayList<String>();
    for (var item : c.listObjects(listing.build())) found.add(item.get().objectName());
    return found;
  }

  static ListObjectsArgs.Builder all() {
    return ListObjectsArgs.builder().bucket(B).recursive(true);
  }

  static boolean exists() throws Exception {
    return c.bucketExists(BucketExistsArgs.builder().bucket(B).build());
  }

  static boolean remove(String versionId, boolean bypass) throws Exception {
    c.removeObject(RemoveObjectArgs.builder().bucket(LOCKED).object("k").versionId(versionId).bypassGovernanceMode(bypass).build());
    return true;
  }

  public static void main(String[] arguments) {
    var endpoint = "http://127.0.0.1:" + arguments[0];
    c = MinioClient.builder().endpoint(endpoint).credentials(arguments[1], arguments[2]).build();
    for (var name : List.of("make bucket", "make bucket again"))
      call(name, () -> { c.makeBucket(MakeBucketArgs.builder().bucket(B).build()); return exists(); });
    call("list buckets", () -> c.listBuckets().stream().anyMatch(each -> each.name().equals(B) && each.creationDate() != null));
    call("put odd keys", () -> {
      for (var key : List.of("p+q", "p q", "z/\u00fc&%.txt", "z/2")) put(B, key, key, Map.of());
      return names(all());
    });
    call("list folders", () -> names(all().recursive(false).useApiVersion1(true).maxKeys(1)));
    call("metadata", () -> {
      put(B, "m", "hello", Map.of("Content-Type", "text/plain", "x-amz-meta-colour", "red"));
      var stat = c.statObject(StatObjectArgs.builder().bucket(B).object("m").build());
      return List.of(stat.size(), stat.etag(), stat.contentType(), stat.userMetadata());
    });
    call("list with metadata", () -> names(all().includeUserMetadata(true).fetchOwner(true)));
    call("range", () -> read(object("m").offset(1L).length(3L)));
    call("missing key", () -> read(object("none")));
    call("copy a key with a plus", () -> {
      c.copyObject(CopyObjectArgs.builder().bucket(B).object("copy").source(CopySource.builder().bucket(B).object("p+q").build()).build());
      return read(object("copy"));
    });
    call("multipart", () -> put(B, "large", "x".repeat(6 << 20), Map.of()).etag());
    call("compose", () -> {
      var sources = List.of("large", "p+q").stream().map(key -> ComposeSource.builder().bucket(B).object(key).build()).toList();
      c.composeObject(ComposeObjectArgs.builder().bucket(B).object("both").sources(sources).build());
      return read(object("both").offset(6L << 20));
    });
    call("if-match any", () -> put(B, "m", "hello", Map.of("If-Match", "*")).etag());
    call("if-none-match other", () -> put(B, "m", "hello", Map.of("If-None-Match", "\"abc\"")).etag());
    call("if-none-match any", () -> put(B, "m", "hello", Map.of("If-None-Match", "*")).etag());
    call("object tags", () -> {
      c.setObjectTags(SetObjectTagsArgs.builder().bucket(B).object("m").tags(Map.of("a", "b")).build());
      return c.getObjectTags(GetObjectTagsArgs.builder().bucket(B).object("m").build()).get();
    });
    call("bucket tags", () -> {
      c.setBucketTags(SetBucketTagsArgs.builder().bucket(B).tags(Map.of("a", "b")).build());
      return c.getBucketTags(GetBucketTagsArgs.builder().bucket(B).build()).get();
    });
    call("lifecycle", () -> {
      var rule = new LifecycleRule(Status.ENABLED, null, new Expiration((ZonedDateTime) null, 9, null), new RuleFilter(""), "a", null, null, null);
      c.setBucketLifecycle(SetBucketLifecycleArgs.builder().bucket(B).config(new LifecycleConfiguration(List.of(rule))).build());
      return c.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(B).build()).rules().get(0).expiration().days();
    });
    call("encryption", () -> c.getBucketEncryption(GetBucketEncryptionArgs.builder().bucket(B).build()).rule());
    call("remove notifications", () -> { c.deleteBucketNotification(DeleteBucketNotificationArgs.builder().bucket(B).build()); return true; });
    call("policy", () -> {
      c.setBucketPolicy(SetBucketPolicyArgs.builder().bucket(B).config("""
          {"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::java/*"}]}
          """).build());
      return fetch(endpoint + "/java/m");
    });
    call("presigned get", () -> fetch(c.getPresignedObjectUrl(GetPresignedObjectUrlArgs.builder().method(io.minio.http.Method.GET).bucket(B).object("p+q").build())));
    call("assume role", () -> {
      var session = new io.minio.credentials.AssumeRoleProvider(endpoint, arguments[1], arguments[2], null, null, null, null, null, null, null);
      return MinioClient.builder().endpoint(endpoint).credentialsProvider(session).build().listBuckets().isEmpty();
    });
    call("locked bucket", () -> {
      c.makeBucket(MakeBucketArgs.builder().bucket(LOCKED).objectLock(true).build());
      return c.getBucketVersioning(GetBucketVersioningArgs.builder().bucket(LOCKED).build()).status();
    });
    call("versions", () -> {
      version = put(LOCKED, "k", "one", Map.of()).versionId();
      remove(null, false);
      return read(object("k").bucket(LOCKED).versionId(version)) + names(all().bucket(LOCKED).includeVersions(true));
    });
    call("retention", () -> {
      var retention = new Retention(RetentionMode.GOVERNANCE, ZonedDateTime.parse("2099-01-01T00:00:00Z"));
      c.setObjectRetention(SetObjectRetentionArgs.builder().bucket(LOCKED).object("k").versionId(version).config(retention).build());
      return c.statObject(StatObjectArgs.builder().bucket(LOCKED).object("k").versionId(version).build()).retentionRetainUntilDate();
    });
    call("remove a retained version", () -> remove(version, false));
    call("bypass governance", () -> remove(version, true));
    Callable<Object> removeBucket = () -> { c.removeBucket(RemoveBucketArgs.builder().bucket(B).build()); return exists(); };
    call("remove a bucket with objects", removeBucket);
    call("remove listed objects", () -> {
      var objects = names(all()).stream().map(DeleteObject::new).toList();
      for (var failure : c.removeObjects(RemoveObjectsArgs.builder().bucket(B).objects(objects).build())) return failure.get().code();
      return names(all());
    });
    call("remove bucket", removeBucket);
    System.exit(0); // the HTTP client's threads would wait for a minute
  }
}

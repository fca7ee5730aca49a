<!-- Lists the jars to download. tests/bench/install sets the version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>framegate</groupId>
  <artifactId>perftest</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>perf-test</artifactId>
      <version>${perftest.version}</version>
    </dependency>
  </dependencies>
</project>

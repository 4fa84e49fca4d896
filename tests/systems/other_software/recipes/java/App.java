import com.sun.net.httpserver.HttpServer;
import java.io.FileOutputStream;
import java.io.PrintStream;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;

/** Reads its token once, and admits the requests that have it. An orderly stop is recorded. */
public class App {
    public static void main(String[] arguments) throws Exception {
        if (System.getProperty("user.name").equals("?")) {
            throw new IllegalStateException("the uid has no name");
        }
        var token = Files.readString(Path.of("/run/secrets/app-token"));
        var port = Integer.parseInt(Files.readString(Path.of("port")));
        var stops = new PrintStream(new FileOutputStream("stops", true));
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stops.println("stop")));
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", port), 0);
        server.createContext("/", exchange -> {
            var given = exchange.getRequestHeaders().getFirst("Authorization");
            exchange.sendResponseHeaders(token.equals(given) ? 200 : 401, -1);
            exchange.close();
        });
        server.start();
    }
}

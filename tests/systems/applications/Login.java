import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.sql.SQLException;

/** Logs in to the database again and again, and prints one line for each attempt. */
public class Login {
    public static void main(String[] arguments) throws Exception {
        String url = Files.readString(Path.of("/srv/jdbc-url"));
        while (true) {
            try (var connection = DriverManager.getConnection(url);
                    var rows = connection.createStatement().executeQuery("SELECT current_user")) {
                rows.next();
                System.out.println(rows.getString(1));
            } catch (SQLException error) {
                System.out.println(error.getMessage().replace('\n', ' '));
            }
            Thread.sleep(1000);
        }
    }
}
